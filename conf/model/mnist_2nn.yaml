# The "2NN" of McMahan et al. 2017, any image shape; 199,210 parameters for 1x28x28
_target_: distsgd.models.mnist_2nn
