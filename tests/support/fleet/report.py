"""What a fleet has observed. Times are seconds since its start."""

import collections
import dataclasses
import math

from support.fleet.workloads import Outcome

PERIOD_S = 0.25
# Service is normal in a period if this share of the calls that were due in it succeeded within `PROMPT_S`.
NORMAL_SHARE = 0.95
PROMPT_S = 0.5
# Service has recovered only if it stays normal at least this long.
STEADY_S = 3


@dataclasses.dataclass
class Period:
    # The calls that were scheduled in the period, and how many of them succeeded promptly.
    due: int = 0
    prompt: int = 0
    # The attempts that ended in the period.
    outcomes: collections.Counter[Outcome] = dataclasses.field(default_factory=collections.Counter)


class Report:
    def __init__(self) -> None:
        self.periods: dict[int, Period] = collections.defaultdict(Period)
        # For how long calls were scheduled.
        self.seconds = 0.0
        self.connections = 0
        self.throttles_without_delay = 0
        self.throttles_that_closed = 0
        self.first_rejection = b""
        # The longest delay of the client itself, and the share of a core that it used.
        self.late_s = 0.0
        self.cores = 0.0

    def at(self, time: float) -> Period:
        return self.periods[int(time / PERIOD_S)]

    def numbers(self, begin: float, end: float | None) -> range:
        """The periods from the one that contains `begin` to the last that is complete at `end`."""
        return range(int(begin / PERIOD_S), int((self.seconds if end is None else end) / PERIOD_S))

    def total(self, outcome: Outcome) -> int:
        return sum(period.outcomes[outcome] for period in self.periods.values())

    def rate(self, outcome: Outcome, begin: float = 0, end: float | None = None) -> float:
        """The attempts per second that ended with this outcome."""
        numbers = self.numbers(begin, end)
        return sum(self.periods[number].outcomes[outcome] for number in numbers) / (len(numbers) * PERIOD_S)

    def prompt_share(self, begin: float, end: float) -> float:
        periods = [self.periods[number] for number in self.numbers(begin, end)]
        return sum(period.prompt for period in periods) / sum(period.due for period in periods)

    def recovery_s(self, since: float) -> float:
        """The time until service was normal in every later period. It is infinite without a recovery."""
        normal = since
        for number in self.numbers(since, None):
            period = self.periods[number]
            if period.prompt < NORMAL_SHARE * period.due:
                normal = (number + 1) * PERIOD_S
        return normal - since if normal <= self.seconds - STEADY_S else math.inf

    def __str__(self) -> str:
        calls = sum(period.due for period in self.periods.values())
        outcomes = [f"{self.total(one)} {one.name.lower()}" for one in Outcome if self.total(one)]
        served = [f"{self.rate(Outcome.SERVED, at, at + 1):.0f}" for at in range(int(self.seconds))]
        return (
            f"{calls / self.seconds:.0f} calls/s for {self.seconds:.0f} s; attempts: {', '.join(outcomes)}\n"
            f"  served in each second: {' '.join(served)}\n"
            f"  the client opened {self.connections} connections, used {self.cores:.2f} cores, "
            f"and was at most {1000 * self.late_s:.0f} ms late"
        )
