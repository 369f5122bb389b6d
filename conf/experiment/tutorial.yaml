# @package _global_
# Another name for experiment=digits_adamw.
defaults:
  - digits_adamw
