# No virtual cluster: the run uses real processes. launcher=simulated defaults to default/10gbe.yaml.
{}
