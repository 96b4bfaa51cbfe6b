# Top-k (Stich et al. 2018): send the largest entries, with their indices.
_target_: distsgd.algorithms.compression.sparsification.TopK
kept: 0.1                  # the fraction of the entries that is sent
feedback: true             # add the compression error to the next message
torch_topk: false          # always search with torch.topk: slower on long vectors, and breaks ties differently
