"""The search for the best value of a setting: `optimizer.lr=tune`, `algorithm.mu=tune`."""
