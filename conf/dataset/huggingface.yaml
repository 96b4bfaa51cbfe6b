# Images or a table of numbers, read by Hugging Face's `datasets` and decoded once. See docs/data.md
_target_: distsgd.runner.data.huggingface.huggingface
name: null                 # on the hub, such as flwrlabs/femnist; or else:
root: null                 # a parquet, CSV or JSON file; a folder of those or of images; or what save_to_disk wrote
subset: null               # the dataset's configuration, if it has several
revision: null             # a branch, tag or commit on the hub; null: the newest, when it is first used
inputs: null               # a column or a list of them; null: the column of images, else all others but an id or index
ignore: []                 # columns of a table that are no input
label: null                # null: the column named label, target or class, else the only one that has class names
regression: false          # true: the labels are real targets, which need problem.loss
client: null               # the column that names each sample's client; it sets sampling=natural and `clients`
train_split: null          # null: train, or the only split
test_split: null           # null: test if it has labels, else validation, else a held-out part of the training split
held_out: 0.1              # that part: this share of each client's samples, or else of each class; the same for all seeds
separator: null            # of a CSV file, such as "';'"; null: a comma, or a tab for .tsv
size: null                 # scale and crop the images to this width and height; null: all must have one size
augment: false             # pad by an eighth of the height and crop at random
flip: false                # flip half of the training images horizontally
most_clients: null         # keep only the samples of N random clients, the same for all seeds; null: of all
train_samples: null        # train on only N samples, spread evenly; null: all
test_samples: null         # evaluate on only N samples, spread evenly; null: all
