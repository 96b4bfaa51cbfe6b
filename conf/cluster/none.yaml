# No virtual cluster: the run uses real processes. launcher=simulated defaults to cluster=10gbe.
{}
