"""services/sqs/checksums.py and texts.py: what a message may be, and how its receiver checks it."""

import pytest

from mufakat_server.services.sqs.checksums import md5_of_attributes, md5_of_text
from mufakat_server.services.sqs.errors import SqsError
from mufakat_server.services.sqs.shapes import MessageAttributeValue
from mufakat_server.services.sqs.texts import check_text


def test_the_sum_of_a_body_is_of_its_bytes():
    assert md5_of_text("hello") == "5d41402abc4b2a76b9719d911017c592"


def test_the_sum_of_attributes_is_what_the_service_answers():
    """Recorded from Amazon's service by those who test against it."""
    sent = {"timestamp": MessageAttributeValue("Number.java.lang.Long", "1493147359900")}

    assert md5_of_attributes(sent) == "2e2e4876d8e0bd6b8c2c8f556831c349"


def test_the_order_of_attributes_does_not_matter_and_each_part_does():
    a, b = MessageAttributeValue("String", "x"), MessageAttributeValue("Binary", binary_value=b"x")
    others = [{"a": b, "b": a}, {"a": a}, {"a": a, "b": MessageAttributeValue("Binary", "x")}]

    assert md5_of_attributes({"a": a, "b": b}) == md5_of_attributes({"b": b, "a": a})
    assert len({md5_of_attributes(each) for each in [{"a": a, "b": b}, *others]}) == 4


@pytest.mark.parametrize("text", ["", "\t\n\r ~", "é\ud7ff\ue000\ufffd\U00010000\U0010ffff"])
def test_what_xml_can_hold_may_be_sent(text):
    check_text(text)


@pytest.mark.parametrize("character", ["\0", "\x0b", "\x1f", "\ufffe", "\uffff"])
def test_what_it_cannot_hold_is_named(character):
    with pytest.raises(SqsError, match=f"InvalidMessageContents: The character #x{ord(character):X} at position 2"):
        check_text(f"ab{character}")
