"""What a training does beside training if `distsgd join` has started it. docs/start.md is its manual."""
