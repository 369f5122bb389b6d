"""Tests what Twinclock assumes about a user's code. `harness/runner/checks/assumptions.py` runs the tests.

| we assume | tested or ensured by |
|---|---|
| two builds of a model share nothing that trains | `shared_layers.py` |
| the evaluated model and loss are the trained ones | `changed_attributes.py` |
| the test set is the same each time it is read | `harness/problems/users/custom/random_test_set.py` |
| the loss can take the outputs of eval mode | `harness/problems/users/custom/eval_mode.py` |
| all processes have the same data | `harness/state/seeded_imports.py`, `harness/problems/sample_sketch.py` |
| the caller of `result.model` has them too | `harness/problems/sample_sketch.py` |
"""
