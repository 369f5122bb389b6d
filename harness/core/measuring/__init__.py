"""The values that workers measure during a run.

measures.py  their kinds, and the statistics that the summary reports
tally.py     counts values in memory that does not grow with their number
"""
