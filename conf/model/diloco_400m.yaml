# The largest model of the DiLoCo paper: 391 million parameters with dataset.length=1024 and 32,000 tokens
_target_: distsgd.models.gpt
layers: 12                 # number of transformer blocks
heads: 12                  # attention heads per block
width: 1536                # embedding size; the MLPs are four times as wide
head_width: 128            # size of keys and values per head; null: width / heads
dropout: 0.0               # dropout probability after the embeddings, the attention and the MLPs
