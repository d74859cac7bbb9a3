from pgbr.util.groups import linked_groups


def test_linked_items_form_groups_in_their_original_order():
    links = [("e", "c"), ("b", "d"), ("c", "a"), ("a", "e"), ("f", "unknown"), ("unknown", "b")]
    assert linked_groups("abcdef", links) == [["a", "c", "e"], ["b", "d"], ["f"]]
