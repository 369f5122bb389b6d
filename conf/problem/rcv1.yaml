# Logistic regression on RCV1 (Lewis et al., 2004) from LIBSVM: 20,242 news stories. Its rates were not tuned on these data.
defaults:
  - logistic_regression
  - _self_

path: rcv1_train.binary  # the training set, whose last rows are held out; problem.download=true fetches it
target_loss: null  # train/loss; none was measured
