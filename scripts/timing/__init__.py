"""Starting and timing runs."""
