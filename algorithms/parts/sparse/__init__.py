"""Steps that touch and send only the used rows of a table, which is a parameter such as `nn.Embedding(sparse=True)`.

`sgd` and `hogwild` update the rows in place. Under `all_reduce` and `ddp` every worker gathers and adds the rows of
all. A push to a parameter server has the gradient's rows, and a pull has those that changed since that worker's last
pull.

With `SparseAdam`, dense parameters get `Adam` with the same options. A user's optimizer gets sparse gradients if a few
steps show that it changes no other rows, except on servers.
"""
