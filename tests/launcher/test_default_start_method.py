"""A simulated rank forks its DataLoader's workers, but refuses what Python could not send to its fork server."""

import pytest

# Python warns whenever it formats the stack of a script that a spawned process has imported.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:Module globals is missing")]

HEAD = """
import multiprocessing, os, threading, time
import torch, torch.distributed as dist, torch.multiprocessing as mp

class Rows(torch.utils.data.Dataset):
    def __init__(self, kept=None):
        self.rows, self.kept = torch.ones(8, 2), kept
    def __len__(self):
        return 8
    def __getitem__(self, index):
        return self.rows[index]

def load(rows, **options):
    batches = iter(torch.utils.data.DataLoader(rows, 4, num_workers=1, **options))
    assert batches._data_queue._rlock._semlock.name is None  # a name would outlive a killed rank
    total = sum(batch.sum().item() for batch in batches)
    print(total, rows.rows.is_shared())

def train(rank, queue=None):
    os.environ.update(MASTER_ADDR="localhost", MASTER_PORT="29517")
    dist.init_process_group("gloo", rank=rank, world_size=1)
    load(Rows(queue or (lambda: 0)))

if __name__ == "__main__":
    """
FLAGS = "--hardware sim_cpu --nproc-per-node 1"
REFUSED = {
    "a lambda": "load(Rows(), collate_fn=lambda rows: torch.stack(rows))",
    "a lock of threads": "load(Rows(threading.Lock()))",
    "a helper process": "multiprocessing.Process(target=lambda: 0).start()",
    "in a spawned rank": "mp.spawn(train)",
    "in a rank's own Process": "mp.Process(target=train, args=(0,)).start()",
}
ACCEPTED = {
    "shared objects": "load(Rows([mp.Value('i'), mp.Queue(), mp.Event(), mp.Pipe()]))",
    "replaced functions": "load(Rows([time.time, time.sleep, dist.barrier, torch.cuda.synchronize]))",
    "torch's seeding": "load(Rows(), worker_init_fn=torch.manual_seed)",
    "fork for the loader": "load(Rows(lambda: 0), multiprocessing_context='fork')",
    "fork unless set": "mp.get_start_method() == 'fork' or mp.set_start_method('fork', True); train(0)",
    "forked ranks": "mp.start_processes(train, start_method='fork')",
    "fork for all": "mp.set_start_method('fork'); mp.Process(target=train, args=(0,)).start()",
    "a queue for a spawn": "mp.spawn(train, (mp.Queue(),))",
}


@pytest.mark.parametrize("name", REFUSED)
def test_what_python_cannot_pickle_fails(launch, name):
    done = launch(HEAD + REFUSED[name], FLAGS)
    assert not any("16.0" in line for line in done.lines) and "pickle" in done.words


@pytest.mark.parametrize("name", ACCEPTED)
def test_what_python_accepts_is_forked_and_timed(launch, name):
    done = launch(HEAD + ACCEPTED[name], FLAGS)
    assert done.status == 0 and done.lines[-1].endswith("16.0 False")
    assert "not timed" not in done.words and "leaked" not in done.words


def test_a_list_of_samples_is_pickled_once_for_all_workers_and_epochs(launch):
    script = """
import torch
class Sample:
    def __reduce__(self):
        print("pickled")
        return Sample, ()
loader = torch.utils.data.DataLoader([Sample()], num_workers=2, collate_fn=len)
print([list(loader) for _ in range(2)])
"""
    done = launch(script, FLAGS)
    assert [line.split("] ", 1)[-1] for line in done.lines] == ["pickled", "[[1], [1]]"]


def test_the_pool_of_hugging_faces_datasets_ends(launch):  # it polls until the clock has moved
    pytest.importorskip("multiprocess")
    script = """
import multiprocess
if __name__ == "__main__":
    with multiprocess.Pool(1) as pool:
        print(pool.map(abs, [-7]))
        pool.close()
        pool.join()
"""
    done = launch(script, FLAGS)
    assert done.status == 0 and done.lines[-1].endswith("[7]")
