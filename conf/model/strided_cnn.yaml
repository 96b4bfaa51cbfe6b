# Two convolutions with stride 2 and a linear layer, images of at least 8x8; 7,074 parameters for 1x28x28
_target_: distsgd.models.strided_cnn
