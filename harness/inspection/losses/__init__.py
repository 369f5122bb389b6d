"""Finds how a loss adds up over the parts of a batch, so that ranks, micro-batches and evaluation match one batch.

`reductions` watches a loss compute its means and sums, and `sites` identifies their call sites. `terms` has the
arithmetic of their weights, and `counts` the rules that count labels before a forward pass. `finding` finds the terms
and rules before a run, by `dry_runs` on some `samples`, and `shares` notices a count that it has missed.
`whole_set` computes the loss of a whole data set. `graph` notices during training a sum or a mean that the dry runs
have missed.
"""
