"""What a user asks for, as a `Request`. Only this package reads or writes the words of a command line."""
