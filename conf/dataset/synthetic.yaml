# Synthetic images of any shape: smooth class prototypes plus smooth noise
_target_: distsgd.runner.data.synthetic.synthetic
shape: [3, 32, 32]         # channels, height, width
classes: 10
train_samples: 10000
test_samples: 2000
separation: 3.0            # larger is easier; with 3 and 10 classes, the best possible accuracy is 88 %
task_seed: 0               # picks the task; the run's seed does not change the data
