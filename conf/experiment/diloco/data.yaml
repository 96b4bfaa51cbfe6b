title: Shuffled data against one document per worker
source: table that varies the number of workers, with i.i.d. and non-i.i.d. data (from the paper's text)
notes:
  - The paper gives each worker texts that a pretrained model finds similar. Here each worker gets a play, or part of
    one.
  - virtual: The paper's 64 workers are left out, because they would take as long as all other runs of this study
      together.
table: {by: [sampling, workers], values: [loss, bits_per_byte]}
figures:
  - {x: nodes, y: loss, by: [sampling]}
paper:
  - algorithm=allreduce_then_diloco algorithm.after_steps=24000 algorithm.then.period=500 nodes=4,8,16,64 sampling=global_batches,by_label seed=0
virtual:
  - algorithm=allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=20 sampling=global_batches,by_label seed=0,1,2
  - algorithm=allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=20 nodes=4,16 sampling=global_batches,by_label seed=0
laptop:
  - algorithm=allreduce_then_diloco algorithm.after_steps=80 algorithm.then.period=10 nodes=2,4 sampling=global_batches,by_label seed=0,1,2
