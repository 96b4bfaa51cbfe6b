"""What a method needs of a user's loop to step ahead: postponed clipping, late steps and provisional ones."""
