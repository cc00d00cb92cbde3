"""Measured figures and their limits."""


class Figures:
    """Prints every figure, and fails at the end of the `with` block if any exceeded its limit."""

    def __init__(self):
        self.exceeded = []

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        if error is None and self.exceeded:
            raise AssertionError("over the limit:\n" + "\n".join(self.exceeded))

    def check(self, what, value, limit, unit):
        line = f"{what}: {value:.1f} {unit} (limit {limit:g})"
        print(line, flush=True)
        if value > limit:
            self.exceeded.append(line)
