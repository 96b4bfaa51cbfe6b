# GPT-2 (Radford et al. 2019): 124,439,808 parameters with dataset.length=1024 and its 50,257 tokens
_target_: distsgd.models.gpt
layers: 12                 # number of transformer blocks
heads: 12                  # attention heads per block
width: 768                 # embedding size; the MLPs are four times as wide
head_width: null           # size of keys and values per head; null: width / heads
dropout: 0.0               # dropout probability after the embeddings, the attention and the MLPs
