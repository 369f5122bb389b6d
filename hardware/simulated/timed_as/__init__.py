"""Runs a small model's training with the step times of a large model, for the setting `timed_as`.

    recording   follows a prediction of the large model, and finds what its work costs: a `Profile`
    playing     charges these costs to the ranks that train the small model
    sizes       gives the messages between replicas the large model's sizes
    profile     the costs that the prediction passes to the training run
    run         runs the prediction, and then the training

If all workers form one synchronous replica, a whole step is one piece of work. Otherwise the pieces are the functions
that `inner_work` marks, and all that happens between replicas is simulated at the large model's size.
"""
