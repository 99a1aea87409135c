"""The invariants of the operator test."""

TRUTHFUL = "the verdict is never better than the truth"
GUARDED = "no command without an override makes an object unreadable"
RECOVERABLE = "the printed remedies restore health"
QUIET = "an undisturbed system raises no alarm"
DATED = "a wrong date ends no lock and expires nothing"
COMPLETED = "the scenario runs to its end"
INVARIANTS = (TRUTHFUL, GUARDED, RECOVERABLE, QUIET, DATED, COMPLETED)
