"""The options of `compression=`, which shrink gradients, parameter changes and differences between neighbours."""
