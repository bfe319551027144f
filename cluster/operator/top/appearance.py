"""The layout and the colours of the view, as Textual CSS.

Only the terminal's own colours are used: they are legible on light and on dark backgrounds.
"""

from typing import Final

STYLESHEET: Final = """
Screen { padding: 0 1; overflow: hidden; }
#title { height: 1; text-wrap: nowrap; text-overflow: ellipsis; }
#latency { height: auto; min-height: 1; }
#latency.-used { margin-bottom: 1; }
#header { height: 1; text-wrap: nowrap; }
#nodes { height: auto; max-height: 70%; scrollbar-size-vertical: 1; overflow-x: hidden; }
VerticalScroll { scrollbar-size-vertical: 1; }
#problem, #notes, #notices, #failovers, #events { display: none; }
#problem.-used, #notes.-used, #notices.-used, #failovers.-used, #events.-used { display: block; }
#problem, #notes, #notices { height: auto; margin-top: 1; }
#failovers { height: auto; margin-top: 1; text-wrap: nowrap; text-overflow: ellipsis; }
#events { height: 1fr; margin-top: 1; text-wrap: nowrap; text-overflow: ellipsis; }
Footer, FooterKey, FooterKey .footer-key--key, FooterKey .footer-key--description {
    background: ansi_default; color: ansi_default;
}
Footer.-compact FooterKey { margin-right: 2; }
Confirmation { align: center middle; background: transparent; padding: 0; }
Confirmation Static {
    width: auto; max-width: 76; height: auto; padding: 0 2; border: round ansi_default;
}
"""
