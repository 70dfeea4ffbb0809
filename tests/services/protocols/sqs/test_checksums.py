"""Tests the MD5 checksums and the allowed characters of SQS messages."""

import pytest

from mufakat_server.services.protocols.sqs.checksums import md5_of_attributes
from mufakat_server.services.protocols.sqs.errors import SqsError
from mufakat_server.services.protocols.sqs.shapes import MessageAttributeValue
from mufakat_server.services.protocols.sqs.texts import check_text


def test_attribute_checksum_matches_amazon_sqs():
    """A third party recorded the expected value from Amazon SQS."""
    sent = {"timestamp": MessageAttributeValue("Number.java.lang.Long", "1493147359900")}

    assert md5_of_attributes(sent) == "2e2e4876d8e0bd6b8c2c8f556831c349"


def test_checksum_ignores_attribute_order_but_covers_every_part():
    a, b = MessageAttributeValue("String", "x"), MessageAttributeValue("Binary", binary_value=b"x")
    others = [{"a": b, "b": a}, {"a": a}, {"a": a, "b": MessageAttributeValue("Binary", "x")}]

    assert md5_of_attributes({"a": a, "b": b}) == md5_of_attributes({"b": b, "a": a})
    assert len({md5_of_attributes(each) for each in [{"a": a, "b": b}, *others]}) == 4


@pytest.mark.parametrize("text", ["", "\t\n\r ~", "é\ud7ff\ue000\ufffd\U00010000\U0010ffff"])
def test_characters_allowed_in_xml_are_accepted(text):
    check_text(text)


@pytest.mark.parametrize("character", ["\0", "\x0b", "\x1f", "\ufffe", "\uffff"])
def test_character_not_allowed_in_xml_is_named_in_the_error(character):
    with pytest.raises(SqsError, match=f"InvalidMessageContents: Invalid binary character '#x{ord(character):X}'"):
        check_text(f"ab{character}")
