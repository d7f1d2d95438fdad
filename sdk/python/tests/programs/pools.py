"""Other people's code on the executor: pools.py grid_search|dask_graph|tests_of_cpython|tests_of_joblib"""

import importlib.util
import sys
import unittest

import ciro

client = ciro.Client()

# The tests that cannot pass, each with the reason.
SKIPPED = dict.fromkeys(
    ["test_interpreter_shutdown", "test_submit_after_interpreter_shutdown", "test_hang_gh83386"],
    "it imports the executor's class from concurrent.futures; test_executor.py covers the end of a program",
) | dict.fromkeys(
    [f"test_nested_loop[{parent}-ciro]" for parent in ["loky", "back_compat_backend", "ciro"]],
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


globals()[sys.argv[1]]()
