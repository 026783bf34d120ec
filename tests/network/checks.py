"""Compares what the processes have reported with each other, and with the final state."""
import bisect
from dataclasses import dataclass

from two_leaders import Term, overlaps


@dataclass(kw_only=True)
class ProcessTerm(Term):
    process: object
    acts: list[float]
    deposed: bool


def terms_of(processes, finished):
    """The intervals in which a process believed that it leads, by their beginnings."""
    terms = []
    for process in processes:
        ends = {fields[0]: at for at, fields in process.all("end")}
        for at, (token,) in process.all("begin"):
            span = (at, ends.get(token, process.ended or finished))
            acts = [at for at, fields in process.all("act") if fields[0] == token]
            # A holder that was stopped drops its work only when it runs again. If it has not acted since, its term was
            # over when it continued.
            for _, continued in process.stops:
                if span[0] < continued < span[1] < continued + 0.1 and max(acts, default=0) < continued:
                    span = (span[0], continued)
            deposed = token in ends and not (process.ended and ends[token] >= process.ended - 0.01)
            terms.append(ProcessTerm(process.name, *span, int(token), process.stops,
                                     process=process, acts=acts, deposed=deposed))
    return sorted(terms, key=lambda term: (term.began, term.ended))


def check_election(terms, window, is_excused):
    """The figures of one election in one round. Time in which a holder was stopped is no overlap."""
    overlap = sum(it.seconds for it in overlaps(terms) if window[0] <= it.late.began < window[1])
    stale_acts = 0
    leaderless = 0
    covered = window[0]
    for index, new in enumerate(terms):
        if window[0] <= new.began < window[1]:
            stale_acts += sum(at > new.began for old in terms[:index] for at in old.acts)
        if new.began < window[1]:
            leaderless += max(0, new.began - covered)
            covered = max(covered, new.ended)
    deposed = [it for it in terms if it.deposed and window[0] <= it.ended < window[1] and not is_excused(it.process)]
    successor = min((it.began - window[0] for it in terms if window[0] <= it.began < window[1]), default=None)
    return dict(overlap=overlap, stale_acts=stale_acts, leaderless=leaderless + max(0, window[1] - covered),
                deposed=len(deposed), successor=successor)


def check_data(processes, dump, dumped):
    """Compares what each process was told with the final state and its history."""
    wrong = dict(lost=0, doubled=0, phantom=0, stale_reads=0, watch_gaps=0, bad_tokens=0)
    history = [(key, value, int(revision)) for _, (key, value, revision) in dump.all("history")]
    state = {key: (value, int(revision), int(version)) for _, (key, value, revision, version) in dump.all("state")}
    revisions, where = [revision for _, _, revision in history], {}
    for key, value, revision in history:
        where.setdefault((key, value), []).append(revision)
    known, acknowledged = [], 0
    for process in processes:
        for at, (key, value, outcome) in process.all("write"):
            found = where.get((key, value), [])
            if at < dumped and outcome.isdigit():
                acknowledged += 1
                in_state = key == "d/counter" or state.get(key) == (value, int(outcome), 1)
                wrong["lost"] += int(outcome) not in found or not in_state
                known += [(at, int(outcome))] * (key == "d/counter")
            wrong["doubled"] += len(found) > 1
            wrong["phantom"] += outcome == "no" and bool(found)
        known += [(at, int(fields[1])) for at, fields in process.all("read")]
        seen = [int(fields[0]) for _, fields in process.all("seen") if int(fields[0]) <= revisions[-1]]
        first = bisect.bisect_left(revisions, seen[0]) if seen else 0
        wrong["watch_gaps"] += seen != (revisions[first:first + len(seen)] if process.ended else revisions[first:])
    counts = [int(value.split("/")[0]) for key, value, _ in history if key == "d/counter"]
    wrong["lost"] += counts != list(range(1, state["d/counter"][2] + 1))
    known.sort()
    times, newest = [at for at, _ in known], [0]
    for _, revision in known:
        newest.append(max(newest[-1], revision))
    reads = [(float(sent), int(revision)) for it in processes for _, (sent, revision) in it.all("read")]
    wrong["stale_reads"] = sum(revision < newest[bisect.bisect_left(times, sent - 0.0001)] for sent, revision in reads)
    for election in "mr":
        tokens = [int(value) for key, value, _ in history if key == f"d/fence/{election}"]
        wrong["bad_tokens"] += tokens != sorted(tokens)
    return wrong, dict(writes=acknowledged, reads=len(reads))
