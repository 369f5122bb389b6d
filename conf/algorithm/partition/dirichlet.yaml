# Every label's samples divided in proportions drawn from Dirichlet(alpha) (Yurochkin et al., 2019)
_target_: harness.sampling.splits.Dirichlet
alpha: 0.3  # concentration: the smaller, the fewer labels a client has
