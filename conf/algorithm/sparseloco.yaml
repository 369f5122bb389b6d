# SparseLoCo: DiLoCo with sparse messages of two bits, and error feedback in place of outer momentum (Sarfi et al., 2025).
defaults:
  - diloco
  - override compression: quantized_top_k
  - override optimizer@outer: sgd
  - _self_

learning_rate: 1.0e-2  # learning rate of the inner optimizer on the built-in problems; with your model or data, the problem's rate replaces it
period: 15  # local steps between two synchronizations
outer_learning_rate: 1.0  # learning rate of the outer optimizer
