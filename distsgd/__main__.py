"""`python -m distsgd` is `distsgd` if one of its commands follows, such as `join`. Otherwise it is `run-experiment`."""

import sys

from distsgd.entry_points import run_experiment

if {*sys.argv[1:2]} & {"start", "join", "status", "stop", "fetch", "serve"}:
    from distsgd.cli.main import main

    main()
run_experiment()
