"""The addresses of data sets that load by name, with the checksums that were published for them.

The checksums of MNIST are torchvision's. That of tinyshakespeare is the one that TensorFlow Datasets and Hugging Face's
`datasets` have pinned. The others are on the pages of Fashion-MNIST, CIFAR-10 and MovieLens. None is published on the
LIBSVM page (Chang and Lin, ACM TIST 2011).
"""

from typing import NamedTuple


class PublishedFile(NamedTuple):
    """The address and checksum of a file of a data set.

    Args:
        is_archive: whether the address is a tar or zip archive, in which the file has the name that it has here.
        hash_name: the algorithm of the checksum, as `hashlib` names it.
    """

    address: str
    checksum: str | None = None
    is_archive: bool = False
    hash_name: str = "md5"


_LIBSVM = "https://www.csie.ntu.edu.tw/~cjlin/libsvmtools/datasets/binary/"
_ADULT_AND_WEB = [f"a{part}a" for part in range(1, 10)] + [f"w{part}a" for part in range(1, 9)]
_COMPRESSED = (
    "covtype.libsvm.binary covtype.libsvm.binary.scale gisette_scale gisette_scale.t ijcnn1 ijcnn1.t news20.binary "
    "rcv1_train.binary rcv1_test.binary real-sim"
)
_ON_LIBSVM_PAGE = [
    "mushrooms",
    *(name + suffix for name in _ADULT_AND_WEB for suffix in ("", ".t")),
    *(f"{name}.bz2" for name in _COMPRESSED.split()),
]
_MNIST = "https://ossci-datasets.s3.amazonaws.com/mnist/"
_MNIST_FILES = {
    "train-images-idx3-ubyte.gz": "f68b3c2dcbeaaa9fbdd348bbdeb94873",
    "train-labels-idx1-ubyte.gz": "d53e105ee54ea40749a09fcbcd1e9432",
    "t10k-images-idx3-ubyte.gz": "9fb629c4189551a2d022fa330f9573f3",
    "t10k-labels-idx1-ubyte.gz": "ec29112dd5afa0611ce80d1b7f02629c",
}
_FASHION = "https://raw.githubusercontent.com/zalandoresearch/fashion-mnist/master/data/fashion/"
_FASHION_FILES = {
    "train-images-idx3-ubyte.gz": "8d4fb7e6c68d591d4c3dfef9ec88bf0d",
    "train-labels-idx1-ubyte.gz": "25c81989df183df01b3e8a0aad5dffbe",
    "t10k-images-idx3-ubyte.gz": "bef4ecab320f06d8554ea6380940ec79",
    "t10k-labels-idx1-ubyte.gz": "bb300cfdad3c16e7a12a480ee83cd310",
}
_CIFAR = PublishedFile(
    "https://www.cs.toronto.edu/~kriz/cifar-10-binary.tar.gz", "c32a1d4ab5d03f1284b67883e8d87530", True
)
_CIFAR_FILES = [*(f"data_batch_{part}.bin" for part in range(1, 6)), "test_batch.bin"]
_MOVIELENS_ZIP = "https://files.grouplens.org/datasets/movielens/ml-1m.zip"
_MOVIELENS = PublishedFile(_MOVIELENS_ZIP, "c4d9eecfca2ab87c1945afe126590906", is_archive=True)
_SHAKESPEARE = PublishedFile(
    "https://raw.githubusercontent.com/karpathy/char-rnn/master/data/tinyshakespeare/input.txt",
    "86c4e6aa9db7c042ec79f339dcb96d42b0075e16b8fc2e86bf0ca57e2dc565ed",
    hash_name="sha256",
)

SOURCES = {  # by the path of a file in the user's cache
    **{name: PublishedFile(_LIBSVM + name) for name in _ON_LIBSVM_PAGE},
    **{f"mnist/{name}": PublishedFile(_MNIST + name, md5) for name, md5 in _MNIST_FILES.items()},
    **{f"fashion-mnist/{name}": PublishedFile(_FASHION + name, md5) for name, md5 in _FASHION_FILES.items()},
    **{f"cifar-10-batches-bin/{name}": _CIFAR for name in _CIFAR_FILES},
    "ml-1m/ratings.dat": _MOVIELENS,
    "tinyshakespeare.txt": _SHAKESPEARE,
}
