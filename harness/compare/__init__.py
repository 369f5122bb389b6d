"""Compares runs. Each folder is a step, and imports only from the steps before it.

reading     folders -> a table of runs and one of evaluations, with the role of each varied setting
grouping    runs -> cells of repetitions, twins, and the factors of the study
ranking     cells -> a `Table` for each problem, with a `Row` for each pair of twins and a `Line` for each cell
verdict     lines -> a `Contest` for each condition, which `judge` decides
text        contests -> the conclusion, the map of winners and the printed tables
plots       the same -> figures
reports     all of these -> HTML, CSV, LaTeX, Markdown, PDF and W&B
"""
