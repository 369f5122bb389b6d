# MuLoCo: DiLoCo with Muon as the inner optimizer; algorithm/compression=bins sends two bits (Therien et al., 2025).
defaults:
  - diloco
  - override optimizer: muon
  - _self_

period: 30  # local steps between two synchronizations
