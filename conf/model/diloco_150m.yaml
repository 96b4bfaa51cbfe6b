# The main model of the DiLoCo paper: 151 million parameters with dataset.length=1024 and 32,000 tokens
_target_: distsgd.models.gpt
layers: 12                 # number of transformer blocks
heads: 16                  # attention heads per block
width: 896                 # embedding size; the MLPs are four times as wide
head_width: 64             # size of keys and values per head; null: width / heads
dropout: 0.0               # dropout probability after the embeddings, the attention and the MLPs
