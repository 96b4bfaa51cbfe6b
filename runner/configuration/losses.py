from distsgd.runner.moved import forward

forward(__name__, "distsgd.runner.configuration.failures")
