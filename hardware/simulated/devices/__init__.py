"""The devices of simulated ranks: a core, or an accelerator with streams and memory of its own.

Each rank has one `Device`. Its *host* is the thread that runs the rank's Python. On a CPU, a `HostDevice`, the host
computes too. On an accelerator, a `StreamDevice`, it only *issues* work to *streams*, which execute it in order. To
*charge* a computation is to add its modelled time to the host or a stream. An *exchange* is a collective or a message,
and an `ExchangePart` is one rank's side of it; `communication/exchange.py` defines both.

The engine has the host's virtual time, and each `DeviceStream` has the time at which its work ends. An `ExchangePart`
knows when the device has reached it, and signals its end. The device's `Account` has the past: when the rank computed
or communicated.

device.py             the base class, the device of a CPU, and the `Work` that a collective returns
processor.py          charges a CPU's time; shared_core.py has the part of it that exchanges take
streams.py            an accelerator; engines.py has the parts that its streams share
futures.py            the futures of collectives and messages
account.py            records how a rank spends its time; packing.py keeps that record small
device_memory.py      counts the memory of a device
host_memory.py        the time that a GPU takes to reach its host's memory
background_copies.py  the time of messages that are copied in the background
mixed.py              clusters with several kinds of devices
interfaces.py         what a process group needs of a device and a channel, for ranks that are threads or processes
"""
