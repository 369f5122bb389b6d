# Any scheduler of torch.optim.lr_scheduler, or a function that makes one, by its name
_target_: algorithms.parts.optimizers.torch_schedulers.TorchSchedule
name: torch.optim.lr_scheduler.CosineAnnealingLR  # import path of the class or function
options: {}  # its arguments, such as +algorithm.schedule.options.eta_min=0.001; 10% is a tenth of the run's steps
interval: step  # when scheduler.step() is called: after each step, each epoch, or this number of samples
metric: null  # what a scheduler such as ReduceLROnPlateau gets, such as eval/loss; the model is then evaluated after each interval
warmup_epochs: 0.0  # epochs of linear learning rate warmup (Goyal et al., 2017)
warmup_start: 0.1  # fraction of the learning rate at which warmup starts; no effect without warmup_epochs
