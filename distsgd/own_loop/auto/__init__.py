"""The method "auto": measures the links and the first steps, and then chooses a method. See docs/choosing.md."""
