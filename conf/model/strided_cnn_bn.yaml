# strided_cnn with a BatchNorm after each convolution, images of at least 8x8; 7,098 parameters for 1x28x28
_target_: distsgd.models.strided_cnn_bn
