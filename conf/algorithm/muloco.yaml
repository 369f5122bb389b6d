# MuLoCo: DiLoCo with Muon as the inner optimizer; algorithm/compression=bins sends two bits (Therien et al., 2025).
defaults:
  - diloco
  - override optimizer: muon
  - _self_

learning_rate: 1.0e-2  # learning rate of the inner optimizer on the built-in problems; with your model or data, the problem's rate replaces it
period: 30  # local steps between two synchronizations
