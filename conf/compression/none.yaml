# No compression.
{}
