# A multilayer perceptron that predicts one column of a table from the others: classes or numbers.
_target_: harness.problems.users.table.problem.Table
path: null  # a CSV, Parquet or JSON Lines file, or its http(s) address
label: null  # the column to predict: its name, or its position from 0; -1 is the last
user: null  # the column that says whose row it is, for algorithm/partition=by_user and data=by_user; it is no feature, and training rows without one are left out
header: null  # whether a CSV file has a header; null to tell it from the first rows
task: auto  # classification, regression, or auto: classification if the labels are text or at most 20 different integers
ignore: []  # the names or positions of columns to leave out, such as [id]
categorical: []  # columns that are categories whatever they look like, such as [zip_code]
keep_row_numbers: false  # train also on columns that only number the rows, such as Id; in a sorted file they give the label away
na_is_missing: false  # leave out the rows whose user or declared class is spelled NA, null, ? or the like; otherwise only an empty cell is missing there
decimal: auto  # the decimal separator: point, comma, or auto to tell it from the numbers
test_path: null  # the test set, a file with the same columns; null to hold out test_fraction
download: false  # fetch an address in path or test_path into the user's cache
test_fraction: 0.2  # fraction of the rows, random ones, held out if there is no test_path; 0 for no test set
evaluated_samples: 16384  # curves are measured on at most this many rows of each set, a fixed random subset; of the test set, the summary uses up to 256 times as many, and a target on eval/* 64 times
metrics: {}  # further metrics by name, such as +problem.metrics.f1=sklearn.metrics.f1_score (docs/guides/problems.md)
seed: 0  # seed of the rows that are held out and evaluated; the initial model comes from the seed of the run
hidden_sizes: [64]  # units of each hidden layer; empty for logistic or linear regression
dtype: float32  # dtype of model and data; or float64
learning_rate: 0.005  # learning rate for algorithms that take one sample at a time
minibatch_size: 16  # samples per worker and step
minibatch_learning_rate: 0.05  # learning rate for batches of minibatch_size; unless you set it, a search starts here
target_loss: null  # the train/loss to reach; null for none
