"""`python -m distsgd.cli` is `distsgd`."""

from distsgd.cli.main import main

main()
