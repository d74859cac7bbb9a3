"""The benchmark of shapes marks costs that grow faster than their input."""

from bench.shapes.growth import PARTIES, compare


def line_for(name, *amounts):
    nothing = dict.fromkeys([*PARTIES, "seconds", "memory", "trips", "tool trips"], 0.0)
    return compare("shape", "step", [nothing | {name: amount} for amount in amounts], added_units=90)


def test_linear_cost_is_not_marked():
    line = line_for("worker", 1, 2, 11)
    assert line.cpu_growth == 10
    assert line.marks == ""


def test_fixed_cost_does_not_hide_a_quadratic_one():
    assert line_for("command", 1, 1.2, 21).marks == "command x100"


def test_noise_around_the_fixed_cost_is_not_marked():
    assert line_for("server", 0.2, 0.201, 0.5).marks == ""


def test_round_trips_are_counted_for_each_added_unit():
    assert line_for("trips", 50, 80, 350).trips_each == 3
