# Submits a SLURM job on a cluster. Elsewhere, starts processes on this machine if they fit.
# Set $DISTSGD_LAUNCHER to choose another default, such as your cluster's file in $DISTSGD_CONFIG_DIR.
defaults:
  - /${oc.env:RUN_EXPERIMENT_AUTO,local}@_here_
