# Simulate only the time, for any number of workers: no data, gradients or accuracy. Choose a cost, too.
kind: none
train_samples: 1281167     # an epoch is train_samples // global batch iterations; this is ImageNet-1k's size
batched: false
dtype: float32
autocast: null
channels_last: false
accumulate: 1
compile: false
