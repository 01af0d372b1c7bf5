"""The Go template engine behind `--format`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.common.template.engine import render
from pyswarm.proto.errors import InvalidArgument


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("{{.A}} {{ .B.C }}", "1 x"),
        ("{{json .B}}", '{"C": "x", "D": [1]}'),
        ('{{index .B "C"}}{{index .B "none"}}', "x"),
        ("{{.T}}{{title .B.C}}", "trueX"),
        ("a {{- .A -}} b", "a1b"),
        ("{{.B}}", '{"C": "x", "D": [1]}'),
        ("no action", "no action"),
        ("{{/* nothing */}}{{.B.D | json}}", "[1]"),
        ('{{printf "%s-%v|%q|%5s|%-5s|%03d" .B.C .T "a" "b" "c" .A}}', 'x-true|"a"|    b|c    |001'),
        ('{{"a" | printf "%s%s" "b"}}{{print "a" 1 2 "b"}}{{println .A}}', "baa1 2b1\n"),
        ("{{if .T}}yes{{else}}no{{end}}{{if not .T}}yes{{else if eq .A 1}}one{{else}}no{{end}}", "yesone"),
        ("{{if .None}}a{{else}}b{{end}}{{if not .B.None}}c{{end}}{{range .None}}d{{else}}e{{end}}", "bce"),
        ("{{range $k, $v := .B}}{{$k}}={{$v}} {{end}}{{range .B.D}}{{.}}{{$.A}}{{end}}", "C=x D=[1] 11"),
        ("{{with .B}}{{.C}}{{end}}{{with $b := .B}}{{$b.C}}{{end}}", "xx"),
        ("{{$n := 0}}{{range .B.D}}{{$n = .}}{{end}}{{$n}}", "1"),
        ('{{join (split "a,b" ",") "-"}} {{(index .B.D 0)}} {{len .B.D}} {{slice "abcd" 1 3}}', "a-b 1 1 bc"),
        ('{{and .T "x"}} {{or "" "y"}} {{(.B).C}} {{truncate "abcd" 2}}{{pad "x" 1 1}}', "x y x ab x "),
        ("{{.Labels.one}} {{.Labels.two}}{{if .Labels.two}}!{{end}}", "1 <no value>"),
        ("{{`}} {{`}}", "}} {{"),
        ("{{if not .T}}" + "{{else if not .T}}" * 200 + "{{else}}x{{end}}", "x"),
    ],
)
def test_a_template_is_rendered(template: str, text: str) -> None:
    assert render(template, {"A": 1, "B": {"C": "x", "D": [1]}, "T": True, "Labels": {"one": "1"}}) == text


@pytest.mark.long
@pytest.mark.parametrize(
    ("template", "cause"),
    [
        ("{{.B.None}}", "no such field .B.None"),
        ("{{if .A}}", "a block is not closed"),
        ("{{end}}", "undefined function end"),
        ("{{none .A}}", "undefined function none"),
        ("{{.A .A}}", "only a function takes arguments"),
        ("{{$x}}", "undefined variable $x"),
        ("{{range .A}}{{end}}", "range cannot iterate over 1"),
        ("{{(.A}}", "a parenthesis is not closed"),
        ("{{.A)}}", "an unmatched parenthesis"),
        ("{{index .A}}{{index .A 5 6}}", "invalid arguments for index"),
        ("{{}}", "an action is empty"),
        ('{{printf "%d"}}', "invalid arguments for printf"),
        ('{{printf "%99999d" 1}}{{pad "a" 99999 0}}', "invalid arguments for printf"),
        ("{{if .A}}" * 51 + "{{end}}" * 51, "more than 50 nested blocks"),
        ("{{" + "(" * 51 + ".A" + ")" * 51 + "}}", "more than 50 nested blocks"),
        ("{{.A" + " | json" * 51 + "}}", "more than 50 nested blocks"),
        ("{{.A}}" * 5001, "more than 5,000 actions"),
        ('{{$x := "12345678"}}' + "{{$x = print $x $x}}" * 40, "evaluation takes too many steps"),
        ("{{range $.Many}}" * 5 + "{{end}}" * 5, "evaluation takes too many steps"),
        ("{{.A" + "1" * 5000 + "}}", "no such field"),
        ("{{" + "1" * 5000 + "}}", "too long for a number"),
    ],
)
def test_an_invalid_template_names_the_cause(template: str, cause: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        render(template, {"A": 1, "B": {}, "Many": list(range(100))})
    assert cause in caught.value.message


@pytest.mark.long
@given(st.text(max_size=30))
def test_no_template_breaks_the_renderer(template: str) -> None:
    try:
        output = render("{{" + template, {"A": 1})
    except InvalidArgument as error:
        output = error.remedy
    assert isinstance(output, str)
