# Submits a SLURM job with one task per process; a sweep becomes a job array. Values go to sbatch, and null keeps the
# cluster's default. A file for your own cluster begins with `defaults: [slurm]`; see docs/cluster.md.
kind: slurm
timeout_s: 1800            # longest wait for another worker's message before the run fails
gpus_per_node: 8           # GPUs and processes per node, unless the top-level gpus_per_node is set

# Resources
partition: null            # a name, or a list such as [gpu, spare]: SLURM takes the first that is free
account: null
qos: null
constraint: null           # features that the nodes must have: "a100&ib"
time: null                 # minutes, or HH:MM:SS, D-HH:MM:SS, MM:SS
mem: null                  # memory per node: 64G; 0 asks for all of it
cpus_per_task: null        # cores per process; null: threads_per_worker plus the dataset's loader processes
gres: null                 # GPUs by type, instead of --gpus-per-node: gpu:a100:8
exclude: null              # nodes to avoid: [n7, n12]
nodelist: null             # nodes that the job must use
exclusive: false           # true: share nodes with no other job | user: share them only with your own jobs
dependency: null           # jobs to wait for: afterok:1234
mail_type: null            # [END, FAIL]
mail_user: null
wckey: null
comment: null
additional_parameters: null  # any other option of sbatch: {reservation: spring, nice: 100, overcommit: true}

# Sweeps
array_parallelism: 256     # how many jobs of an array may run at the same time

# Stopping and resuming
independent: false         # true: one job per worker, so preemption takes one worker and not the run. Needs
                           # failures.collective=continue; mem and gres are then per worker. See docs/cluster.md
requeue: true              # requeue the job and resume after preemption, the time limit or a node failure
signal: USR2               # USR2 or USR1: announces the time limit, so that the run saves a checkpoint and stops
signal_delay_s: 90         # seconds between the signal and the time limit; SLURM may send it up to 60 s earlier

# Starting the tasks
setup: []                  # shell lines that run before srun: ["module load cuda/12", "source ~/venv/bin/activate"]
variables: {}              # environment variables of the workers: {NCCL_IB_DISABLE: 1}; the same as hydra.job.env_set
srun_args: []              # added to --cpus-per-task, --export=ALL, --kill-on-bad-exit and --wait=0
python: null               # shell command that starts Python in a task; null: the Python of run-experiment
snapshot: false            # run a copy of the code, so that later edits do not affect queued jobs
