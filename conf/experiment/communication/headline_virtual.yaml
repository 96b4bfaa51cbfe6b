# @package _global_
# The text task of communication/trade, four times as long.
defaults:
  - communication/virtual
  - override /dataset: shakespeare
  - override /model: gpt
  - override /cost: gpt_30m_l40s

batch_size: 8
dataset: {length: 64, test_samples: 250}
model: {layers: 1, heads: 2, width: 32}
cluster: {inter: {bandwidth: 1.25e+8}}
steps: 1920
evaluation: {every_steps: 40}
