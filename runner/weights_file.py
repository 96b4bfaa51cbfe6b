from distsgd.runner.moved import forward

forward(__name__, "distsgd.core.weights_file")
