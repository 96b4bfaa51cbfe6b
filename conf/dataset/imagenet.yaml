# Folders train/<class>/ and val/<class>/ of images, as ImageNet-1k: 1.28 million + 50,000, 1,000 classes
_target_: distsgd.runner.data.imagenet.imagenet
root: null                 # the folder of train/ and val/, or of the classes; null: $DISTSGD_DATA/imagenet, else ./data/imagenet
augment: true              # random resized crop and mirror
crop: 224                  # side of the image that the network sees
resize: 256                # shorter side of a test image before its middle is cropped
loader_processes: null     # per training process; 0 reads in the training process; null: 4, or 0 for a small set
held_out: null             # share of each class that is for evaluation, if there is no train/ and val/; null: 0.1
