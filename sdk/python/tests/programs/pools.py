"""Other people's code on the executor. The argument names one of the functions."""

import functools
import importlib.util
import sys
import time
import unittest

import ciro

client = ciro.Client()

# The tests that cannot pass, each with the reason.
SKIPPED = dict.fromkeys(
    ["test_interpreter_shutdown", "test_submit_after_interpreter_shutdown", "test_hang_gh83386"],
    "it imports the executor's class from concurrent.futures; test_executor.py covers the end of a program",
) | dict.fromkeys(
    [f"test_nested_loop[{parent}-ciro]" for parent in ["loky", "multiprocessing", "back_compat_backend", "ciro"]],
    "it uses the backend's name in a new process, where nobody has registered it",
)


def grid_search():
    from sklearn.datasets import load_iris
    from sklearn.model_selection import GridSearchCV
    from sklearn.svm import SVC

    def scores():
        search = GridSearchCV(SVC(), {"C": [0.1, 1, 10], "kernel": ["rbf", "linear"]}, cv=3, n_jobs=-1)
        return list(search.fit(*load_iris(return_X_y=True)).cv_results_["mean_test_score"])

    with client.executor(3, tags=["grid_search"]) as pool, pool.joblib():
        remote = scores()
    assert remote == scores()


def dask_graph():
    import dask

    squares = [dask.delayed(pow)(number, 2) for number in range(100)]
    graph = dask.delayed(sum)([dask.delayed(divmod)(it, 7)[0] for it in squares[:50]] + squares[50:])
    with client.executor(tags=["dask_graph"]) as pool:
        assert graph.compute(scheduler=pool) == graph.compute(scheduler="sync")


def refusal_of(step, kind=TypeError):
    try:
        step()
    except kind as error:
        return str(error)
    raise AssertionError("it was not refused")


def forest():
    from sklearn.datasets import load_iris
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.model_selection import GridSearchCV

    def predictions():
        search = GridSearchCV(RandomForestClassifier(random_state=1), {"max_depth": [1, 3]}, cv=2, n_jobs=-1)
        search.fit(*(data := load_iris(return_X_y=True)))
        return list(search.cv_results_["mean_test_score"]), list(search.predict(data[0]))

    with client.executor(1, tags=["forest"]) as pool, pool.joblib():
        remote = predictions()
    assert remote == predictions()


def parallel():
    from joblib import Parallel, delayed

    with client.executor(4, tags=["parallel"]) as pool, pool.joblib():
        earlier = pool.submit(time.sleep, 5)
        beside = Parallel(2, return_as="generator")(delayed(time.sleep)(secs) for secs in [4])
        failing = [delayed(time.sleep)(600), delayed(divmod)(1, 0)]
        refusal_of(lambda: Parallel(2)(failing), ZeroDivisionError)
        assert (earlier.result(), list(beside)) == (None, [None])
        assert "initializer" in refusal_of(lambda: Parallel(2, initializer=print)([delayed(abs)(1)]))


def shuffles_of_dask():
    import dask.bag
    import dask.dataframe
    import pandas

    def groups(scheduler):
        bag = dask.bag.from_sequence(range(400), npartitions=4).groupby(lambda number: number % 7)
        return sorted((key, sorted(numbers)) for key, numbers in bag.compute(scheduler=scheduler))

    def rows(scheduler):
        frame = dask.dataframe.from_pandas(pandas.DataFrame({"a": range(400), "b": [1, 2, 3, 4] * 100}), npartitions=3)
        return sorted(frame.shuffle("b").compute(scheduler=scheduler).a)

    for compute in [groups, rows]:
        with client.executor(tags=["refused"]) as pool:
            assert "dataframe.shuffle.method" in refusal_of(functools.partial(compute, pool))
        with (
            client.executor(tags=["shuffles_of_dask"], trusted=True, pickle_results=True) as pool,
            dask.config.set({"dataframe.shuffle.method": "tasks"}),
        ):
            assert compute(pool) == compute("sync")


def tests_of_cpython():
    """Debian's libpython3.11-testsuite has them. Their functions are sent as those of a script are."""
    import cloudpickle
    from test import test_concurrent_futures as suite

    cloudpickle.register_pickle_by_value(suite)

    class Remote(suite.ExecutorMixin):
        executor_type = staticmethod(lambda max_workers=None: client.executor(max_workers, exclude=["*"]))

    tests = unittest.TestSuite()
    for mixin in [suite.ExecutorTest, suite.WaitTests, suite.AsCompletedTests, suite.ExecutorShutdownTest]:
        skips = {name: unittest.skip(why)(lambda _: None) for name, why in SKIPPED.items() if hasattr(mixin, name)}
        case = type(mixin.__name__, (mixin, Remote, unittest.TestCase), skips)
        tests.addTests(unittest.defaultTestLoader.loadTestsFromTestCase(case))
    result = unittest.TextTestRunner(verbosity=2).run(tests)
    sys.exit(not result.wasSuccessful() or result.testsRun < 25)


def tests_of_joblib():
    """Those that joblib runs for each registered backend."""
    import joblib
    import pytest

    class Skips:
        def pytest_collection_modifyitems(self, items):
            for item in items:
                if why := SKIPPED.get(item.name):
                    item.add_marker(pytest.mark.skip(reason=why))

    with client.executor(4, packages=["joblib", "numpy", "pytest"]) as pool:
        with pool.joblib() as config:
            backend = config["backend"]
        joblib.register_parallel_backend("ciro", lambda **_: backend)
        path = importlib.util.find_spec("joblib.test.test_parallel").origin
        sys.exit(pytest.main([path, "-k", "ciro", "-rs", "-q", "-p", "no:cacheprovider", "--tb=short"], [Skips()]))


if __name__ == "__main__":
    globals()[sys.argv[1]]()
