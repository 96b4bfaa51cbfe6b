# @package _global_
# The runs behind the README's figure: the text task of communication/trade, four times as long.
defaults:
  - communication/remedies_virtual

steps: 1920
evaluation: {every_steps: 40}
