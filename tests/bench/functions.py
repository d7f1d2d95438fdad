"""Calls per second of a function that does nothing: `functions.py ciro|ray|ray-groups [CALLS]`.

`functions.py start IMAGE` gives the seconds of a call that imports scikit-learn, and of an empty container.
Run Ray in a network namespace with only loopback, and with RAY_USAGE_STATS_ENABLED=0.
"""

import statistics
import sys
import timeit
from collections.abc import Callable


def mapper(system: str) -> Callable[[range], list[int]]:
    if system == "ciro":
        from ciro import Client

        function = Client().function()(lambda x: x + 1)
        return lambda items: list(function.map(items).results())
    import ray

    ray.init(include_dashboard=False, _node_ip_address="127.0.0.1", logging_level="error")
    one, many = ray.remote(lambda x: x + 1), ray.remote(lambda group: [x + 1 for x in group])

    def in_groups(items: range) -> list[int]:
        size = -(-len(items) // 64)
        groups = ray.get([many.remote(list(items[at : at + size])) for at in range(0, len(items), size)])
        return [value for group in groups for value in group]

    return in_groups if system == "ray-groups" else lambda items: ray.get([one.remote(x) for x in items])


def start(image: str) -> None:
    from ciro import Client

    ciro = Client()
    function = ciro.function(packages=["scikit-learn"], image=image)(lambda: bool(__import__("sklearn.svm")))
    for call in [function.remote, lambda: ciro.run("container", image=image, args=["true"])]:
        print(f"{statistics.median(timeit.repeat(call, number=1, repeat=6)[1:]):.2f}")


if sys.argv[1] == "start":
    start(sys.argv[2])
else:
    run, count, results = mapper(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 100_000, []
    run(range(8))
    seconds = timeit.timeit(lambda: results.extend(run(range(count))), number=1)
    assert results == list(range(1, count + 1))
    print(round(count / seconds))
