# Nodes of 8 GPUs on ideal 10 Gbit/s Ethernet. The latencies, `intra` and `compute` are assumptions.
gpus_per_node: 8
inter:                     # the links between nodes, per direction; each node has one network card
  latency_s: 5.0e-5
  bandwidth: 1.25e+9       # bytes per second: 10 Gbit/s
  efficiency: 1.0          # the fraction of the bandwidth left after protocol overhead
  loss: 0.0                # probability that a message never arrives
  window_bytes: null       # one connection carries at most this much per round trip, as TCP does; null: no limit
intra:                     # the links between the GPUs of a node, per direction
  latency_s: 1.0e-5
  bandwidth: 1.0e+11       # NVLink of a DGX-1
  efficiency: 1.0
  loss: 0.0
links: []                  # exceptions to inter: [{link: [2, 5], both_ways: true, bandwidth: 1.0e+8}, ...]
regions: null              # the AWS region of each node, to use the measured links between them: [virginia, tokyo]
core_bandwidth: null       # bytes per second through a switch that all nodes share; null: no limit
protocol: eager            # eager: send at once | rendezvous: send when the receiver asks, like gloo and NCCL
reduction: ring            # the all-reduce: nccl | gloo (one ring through all GPUs, as these libraries run it) |
                           # ring | tree | recursive_doubling (textbook algorithms: in each node, then across nodes).
                           # Each of n nodes sends almost 2 models with nccl and gloo; 2 (n - 1) / n in 2 (n - 1) rounds
                           # with ring; as many on average in 2 ceil(log2 n) rounds with tree. recursive_doubling, as in
                           # PyTorch's tcp backend of 2018, sends log2 n models in log2 n rounds, or in
                           # floor(log2 n) + 2 if n is not a power of two
add_bandwidth: null        # bytes per second that a node adds up in a textbook all-reduce; null: no time
host_bandwidth: null       # bytes per second at which a message is copied through host memory before it is sent; null: no
                           # copies, as with GPUDirect. An asynchronous method's model then stays on the host, so each
                           # of its steps also takes one such copy and one addition
reduction_link: null       # replaces inter for all-reduces, whose software overhead may differ; null: use inter
compute:
  _target_: distsgd.runner.cluster.compute.Compute
  seconds: auto            # the mean time per mini-batch of any size on one GPU; auto: 5 ms for every 32 samples.
                           # cost.seconds_per_gradient overrides it
  distribution: constant   # constant | lognormal
  sigma: 0.1               # for lognormal: the standard deviation of log(time)
  trace: null              # replay the compute times in a run's folder or rank-*.jsonl, in a loop; GPU r replays
                           # rank r modulo the number of ranks. Times are scaled to `seconds` unless that is null.
  trace_sha256: null       # the hash of the trace; filled in automatically
  slow: null               # GPU rank -> factor, for machines that are always slower: {3: 2.0}
  transient_probability: 0.0 # the probability that a gradient is unusually slow
  transient_factor: 1.0    # how many times longer it then takes
  sleep_ranks: []          # these GPUs sleep after each gradient (Jin et al. 2016)
  sleep_low_s: 0.0         # the sleep time is uniform between sleep_low_s and sleep_high_s
  sleep_high_s: 0.3
