"""Compares runs. Each folder is a step, and imports only from the steps before it.

reading     folders -> a table of runs and one of evaluations, with the role of each varied setting
grouping    runs -> cells of repetitions, twins, and the factors of the study
ranking     cells -> a `RankingTable` per problem, with a `Row` per pair of twins and a `RankedLine` per cell
verdict     lines -> a `Contest` for each condition, which `judge` decides
text        contests -> the conclusion, the map of winners and the printed tables
plots       the same -> figures
reports     all of these -> HTML, CSV, LaTeX, Markdown, PDF and W&B

A `ComparedRun` is one folder. A `Cell` is the runs that differ only in seed or repetition, and a `RankedLine` has the
results of a cell: its time, its speedups and its rank. A `Row` has a real line, a simulated one, or both if they are
*twins*, which train the same. A `RankingTable` has the rows of one problem, and their baselines.

A *factor* is a setting that the study varies on purpose, and the `Design` lists them. Factors tell apart either
*methods*, which are algorithms with their settings, or *conditions*, such as numbers of workers. In a `Contest`, the
methods of one clock compete under one condition: the fastest meets each other one, and the baseline, in a `Duel`.

The measured numbers lie in the runs' summaries and evaluations, and the other objects derive theirs from these. A step
never changes a run. For another target or baseline it makes a copy, so a table's runs may differ from their files.
"""
