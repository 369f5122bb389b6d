# @package _global_
# The older name of experiment=digits_adamw. The tutorial uses experiment=mnist1d.
defaults:
  - digits_adamw
