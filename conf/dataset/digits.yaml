# 1,797 real 8x8 images of handwritten digits, built in: 1,437 for training, 360 for testing, 10 classes
_target_: distsgd.runner.data.digits.digits
augment: false             # pad by 1 pixel and crop at random
train_samples: null        # train on only the first N samples; null: all
test_samples: null         # evaluate on only the first N samples; null: all
