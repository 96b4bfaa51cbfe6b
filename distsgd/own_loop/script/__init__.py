"""The script's own objects as a method sees them: its model, its optimizers and its random numbers."""
