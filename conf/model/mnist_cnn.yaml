# The CNN of McMahan et al. 2017, images of at least 4x4; 1,663,370 parameters for 1x28x28
_target_: distsgd.models.mnist_cnn
