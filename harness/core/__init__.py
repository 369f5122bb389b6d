"""The interfaces and services that algorithms and hardware build on. Each folder imports only from those after it.

worker/         `Worker`, which is all that an algorithm sees of the machine
program/        `Program`: the algorithm, the problem and the budget that hardware executes
evaluation/     how workers evaluate and save a large model together
user_logs/      what a user's metrics pass to `wandb.log`
checkpoints/    when checkpoints are saved, and their files
serialization/  how messages and snapshots pass between processes
contract/       what hardware provides for a worker, above all `Place`
declarations/   what an algorithm tells the harness and the hardware about itself
measuring/      the values that workers measure, and their statistics
"""
