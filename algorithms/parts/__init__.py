"""Building blocks that several families of algorithms share. The families themselves are in the folder above."""
