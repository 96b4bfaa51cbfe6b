# Fine-tune a causal language model or an image classifier of transformers or timm. See docs/data.md
_target_: distsgd.runner.pretrained.pretrained
name: null                 # a name on the Hugging Face hub, such as distilbert/distilgpt2, or a folder
lora: null                 # the rank of LoRA adapters; only they and a classifier's head train. null: all weights train
image_size: null           # width and height of a classifier's input; null: dataset.crop if you set it, else the model's
revision: null             # a branch, tag or commit on the hub; null: the main branch as it is cached
