# Starts one process per GPU or CPU worker on this machine. To use several machines, type the same command on each,
# with the same rendezvous and a different node_rank.
kind: local
timeout_s: 1800            # longest wait for another worker's message before the run fails
rendezvous: null           # where the machines meet: HOST:PORT or tcp://HOST:PORT of the one with node_rank 0, or
                           # s3://BUCKET/NAME; null: all nodes run on this machine
node_rank: 0               # this machine's number, from 0 to nodes - 1
open: false                # true: several machines need no DISTSGD_SECRET, and whoever reaches them can join
variables: {}              # environment variables of the workers: {NCCL_IB_DISABLE: 1}; the same as hydra.job.env_set
