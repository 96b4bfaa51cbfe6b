"""The command `distsgd`. It needs only what the library needs, and only `fetch` loads torch."""
