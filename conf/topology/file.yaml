# A graph from a file of edges or matrices. topology=graph.txt is short for topology=file topology.path=graph.txt.
_target_: distsgd.core.graphs.graph_files.from_file
path: null
weights: auto     # auto: the file's, or else metropolis (undirected) or uniform (directed) | metropolis | uniform
directed: null    # true: each edge goes only from its first node to its second
form: auto        # what the lines of a text file are: auto | matrix | edges | neighbours
name: null        # in tables; null: the path
