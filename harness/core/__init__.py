"""The interfaces and services that algorithms and hardware build on.

worker/       `Worker`, which is all that an algorithm sees of the machine, and the `Program` that it runs
contract/     what hardware provides for a worker, and what an algorithm declares before a run
evaluation/   how workers evaluate and save a large model together
checkpoints/  when checkpoints are saved, and their files
"""
