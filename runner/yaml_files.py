from distsgd.runner.moved import forward

forward(__name__, "distsgd.core.conf.yaml_files")
