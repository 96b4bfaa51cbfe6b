# Your own images, with one folder per class, or ImageNet-1k (1.28 million + 50,000 images). See docs/data.md
_target_: distsgd.runner.data.imagenet.imagenet
root: null                 # contains <class>/, or train/<class>/ and val/<class>/, or is the file that
                           # `experiments pack` wrote; null: $DISTSGD_DATA/imagenet, else ./data/imagenet
augment: true              # random resized crop and flip; false: treat training images like test images
crop: 224                  # width and height of the model's input, in pixels
resize: 256                # test images are scaled to this shorter side, then cropped in the centre
loader_processes: null     # image loaders per training process, at most one per core; null: one per core of its share
                           # of the machine (up to 32 for a GPU, 4 for a CPU), or 0 for a small set
held_out: null             # fraction of each class to evaluate on, if root has no train/ and val/; null: 0.1
reader: auto               # auto: a GPU scales and flips the images; cpu: the loaders do, even with a GPU;
                           # pillow: they use torchvision's transforms on Pillow images, which is slower
class_folders: null        # which of two levels of folders are the classes: outer (<class>/<any>/) | inner (<site>/<class>/);
                           # null: outer, but refuse folders that have the same folders inside
