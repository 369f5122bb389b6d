# @package _global_
# Another name for experiment=digits_adamw. The tutorial uses experiment=mnist1d.
defaults:
  - digits_adamw
