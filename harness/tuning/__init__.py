"""Plans the trials of searches and tunings, and fits the critical batch size. Nothing here runs a trial.

trials           a trial, its result, and the generators that ask for trials
curves           reads the curve of a trial, and says when a trial is over
level            short trials find a rough rate, whose curve gives the target
learning_rate    the race in which a rate meets its neighbours
ladder           one worker races at ever larger batches; read this first
settings         a tuning moves other settings too
stale_rate       lowers a user's rate that stale updates make unstable
"""
