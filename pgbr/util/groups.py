"""Grouping of items, so that a loop over the groups need not search all items each time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable


def group_by[Item, Key](items: Iterable[Item], key: Callable[[Item], Key]) -> defaultdict[Key, list[Item]]:
    """Return the items of each key in their order. Any other key has an empty list."""
    groups = defaultdict[Key, list[Item]](list)
    for item in items:
        groups[key(item)].append(item)
    return groups


def linked_groups[Item](items: Iterable[Item], links: Iterable[tuple[Item, Item]]) -> list[list[Item]]:
    """Return the groups of items that are linked directly or through other items, in their order."""
    group_of = {item: [item] for item in items}
    for one, other in links:
        if one in group_of and other in group_of and group_of[one] is not group_of[other]:
            smaller, larger = sorted((group_of[one], group_of[other]), key=len)
            larger.extend(smaller)
            group_of.update(dict.fromkeys(smaller, larger))
    return list(group_by(group_of, lambda item: group_of[item][0]).values())
