# @package _global_
# The options of Hydra that Twinclock chooses. No experiment could override them if config.yaml chose them itself.
defaults:
  - override /hydra/hydra_logging: none
  - override /hydra/job_logging: none
  - override /hydra/sweeper: twinclock
