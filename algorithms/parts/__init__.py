"""What several families of algorithms are made of. The files in the folder above hold the families themselves."""
