"""A notebook session that stores experiment results along with their history.

Each ``# %%`` line starts a cell. The first cell opens the store, so run it only once.
The other cells can be rerun.
"""

# %%
import revstore
from revstore.codecs import Json

store = revstore.open("experiments", codec=Json(dict[str, float]))
print(store)

# %% Store results, one key per experiment.
for step in range(1, 6):
    store.put("run/a", {"step": step, "loss": 1 / step})
    store.put("run/b", {"step": step, "loss": 2 / step**2})

for pair in store.range(prefix="run/"):
    print(pair.key.decode(), pair.value, "after", pair.version, "changes")

# %% Read an earlier state.
earlier = store.at(revision=5)
print([pair.value["step"] for pair in earlier.range(prefix="run/")])

# %% Get the history as a table, for DuckDB, Polars or pandas.
table = store.to_arrow(prefix="run/", since=0)
for row in table.select(["revision", "key", "value"]).slice(7).to_pylist():
    print(row)


# %% Plot the history.
def plot(key: str, width: int = 40) -> None:
    """Print a run's loss at each revision."""
    for event in store.history(key):
        if event.value is not None:
            loss = event.value["loss"]
            print(f"{event.revision:4} {loss:5.2f} {'#' * round(loss * width / 2)}")


plot("run/b")

# %%
store.close()
