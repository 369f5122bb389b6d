"""Runs a small model's training on the clock of a large one, for the setting `timed_as`.

    recording   follows a prediction of the large model, and finds what its work costs: a `Profile`
    playing     charges these costs to the ranks that train the small model
    sizes       gives the messages between replicas the sizes of the large model's
    profile     what passes from the one run to the other
    run         puts these together

If all workers form one synchronous replica, a whole step is one piece of work. Otherwise the pieces are the functions
that `inner_work` marks, and all that happens between replicas is simulated at the large model's size.
"""
