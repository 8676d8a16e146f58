"""The frames that the client writes, without an agent."""

from __future__ import annotations

import unittest

from parley._frames import frame, template


class Templates(unittest.TestCase):
    def test_template_is_what_the_general_encoder_writes(self) -> None:
        for text in ["", "plain", '"\\\n\x00', "%d 100%", "é\u2028😀", "{}"]:
            for headers in [{}, {text: text}, {"a": text, "b": ""}]:
                more = {"headers": headers, "key": text, "force": True, "attempts": 1}
                want = frame("outbox", node=text, topic=text, timeout="1500ms", **more, ref=7, size=1) + b"x\n"
                self.assertEqual(template("outbox", text, text, 1.5, False, more) % (7, 1, b"x"), want)
