"""The search for learning rates: `optimizer.lr=tune`."""
