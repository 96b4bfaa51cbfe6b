"""What a training does beside training if `distsgd join` has started it. docs/join.md is its manual."""
