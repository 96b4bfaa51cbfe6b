title: The verdicts' comparisons for an MLP, with seeds that were fixed in advance
source: not in the paper; claims hier-k2, hier-k1-s and hier-kavg from the abstract
notes:
  - Seeds 0 to 15 of the other studies were the pilot. For an interval narrower than the pilot's effect or 0.4 points,
    their spread asks for 21 seeds for K2, 4 for K1, 5 for S and 24 for K-AVG.
  - The verdicts rest on hier_avg/trial, and show these runs beside it.
table: {by: [method], values: [top1]}
common:
  virtual: problem.batched=true evaluation.every=0.125 evaluation.own=end
virtual:
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=32 seed=range(20,44)
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=8 seed=range(20,41)
  - algorithm=hier_avg algorithm.K1=8 algorithm.S=4 algorithm.K2=32 seed=range(20,24)
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=2 algorithm.K2=32 seed=range(20,25)
  - algorithm=k_avg algorithm.period=16 seed=range(20,44)
