# Each class is divided among the workers in Dirichlet(alpha) shares, so their shards differ in classes and in size
_target_: distsgd.runner.data.splits.dirichlet
alpha: 0.5                 # > 0; near 0, each class goes to one worker; at 100 there is hardly any skew
seed: null                 # of the split alone; null: the run's seed
least: 10                  # the split is drawn again until each worker has so many samples
capped: false              # true: shards of one size, as in Lin et al. 2021, who join capped shards and cut them again
                           # unequal: only the cap, so a worker that has its equal part gets none of the later classes
