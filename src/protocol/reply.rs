//! Writes replies in the form that the client understands.

use super::Form;
use crate::command::operation::Answer;
use crate::error::{Error, Refusal};

/// Writes replies into a buffer.
pub struct Reply<'a> {
    /// The buffer.
    pub out: &'a mut Vec<u8>,
    /// The form.
    pub form: Form,
}

impl Reply<'_> {
    /// `OK`.
    #[inline]
    pub fn ok(&mut self) {
        match self.form {
            Form::Lines => self.word("OK"),
            _ => self.out.extend_from_slice(b"+OK\r\n"),
        }
    }

    fn word(&mut self, word: &str) {
        let (start, end) = if self.form == Form::Lines { ("", "\n") } else { ("+", "\r\n") };
        [start, word, end].iter().for_each(|part| self.out.extend_from_slice(part.as_bytes()));
    }

    /// A stored value or other bytes; `None` stands for a missing value.
    #[inline]
    pub fn value(&mut self, value: Option<&[u8]>) {
        match (self.form, value) {
            (Form::Lines, None) => self.word("NOT_FOUND"),
            (Form::Lines, Some(value)) => {
                let is_line = !value.iter().any(|byte| matches!(byte, b'\r' | b'\n'));
                let no_line = b"ERROR value is not a line, use RESP";
                self.out.extend_from_slice(if is_line { value } else { no_line });
                self.out.push(b'\n');
            }
            (_, Some(value)) => {
                self.header(b'$', value.len() as i64);
                self.out.extend_from_slice(value);
                self.out.extend_from_slice(b"\r\n");
            }
            (Form::Resp2, None) => self.out.extend_from_slice(b"$-1\r\n"),
            (Form::Resp3, None) => self.out.extend_from_slice(b"_\r\n"),
        }
    }

    /// A number.
    pub fn integer(&mut self, number: i64) {
        match self.form {
            Form::Lines => self.word(&number.to_string()),
            _ => self.header(b':', number),
        }
    }

    /// A refused request.
    pub fn error(&mut self, refusal: &Refusal) {
        let Refusal { code, message } = refusal;
        self.out.extend(match self.form {
            Form::Lines => format!("ERROR {message}\n").into_bytes(),
            _ => format!("-{} {message}\r\n", code.word()).into_bytes(),
        });
    }

    /// The next `len` replies are the elements of a list, in RESP.
    pub fn list(&mut self, len: usize) {
        self.header(b'*', len as i64);
    }

    /// Any answer. In lines, an empty one ends text and lists.
    pub fn answer(&mut self, answer: &Answer) {
        match (answer, self.form) {
            (Answer::Done, _) => self.ok(),
            (Answer::Word(word), _) => self.word(word),
            (Answer::Null, _) | (Answer::NoList, Form::Lines | Form::Resp3) => self.value(None),
            (Answer::NoList, Form::Resp2) => self.out.extend_from_slice(b"*-1\r\n"),
            (Answer::Integer(number), _) => self.integer(*number),
            (Answer::Value(value), _) => self.value(Some(value)),
            (Answer::Refused(reason), _) => self.error(&Error::refused(reason).refusal()),
            (Answer::Failed(line), _) => self.out.extend(format!("-{line}\r\n").into_bytes()),
            (Answer::Text(text), Form::Lines) => {
                text.lines().filter(|line| !line.is_empty()).for_each(|line| self.word(line));
                self.word("");
            }
            (Answer::Text(text), Form::Resp2) => self.value(Some(text.as_bytes())),
            // A verbatim string starts with its format.
            (Answer::Text(text), Form::Resp3) => {
                self.header(b'=', ("txt:".len() + text.len()) as i64);
                self.out.extend(format!("txt:{text}\r\n").into_bytes());
            }
            (Answer::List(answers), Form::Lines) => {
                answers.iter().for_each(|answer| self.answer(answer));
                self.word("");
            }
            (Answer::List(answers), _) => {
                self.list(answers.len());
                answers.iter().for_each(|answer| self.answer(answer));
            }
            (Answer::Map(fields), form) => {
                match form {
                    Form::Resp3 => self.header(b'%', fields.len() as i64),
                    _ => self.list(2 * fields.len()),
                }
                for (name, answer) in fields {
                    self.value(Some(name.as_bytes()));
                    self.answer(answer);
                }
            }
        }
    }

    /// Writes a kind, a number and a line end. Every `GET` does, and `write!` would take longer.
    fn header(&mut self, kind: u8, number: i64) {
        // The longest number has 20 characters. The line is filled from its end.
        let mut line = *b"......................\r\n";
        let (mut at, mut rest) = (line.len() - 2, number.unsigned_abs());
        loop {
            at -= 1;
            line[at] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        if number < 0 {
            at -= 1;
            line[at] = b'-';
        }
        line[at - 1] = kind;
        self.out.extend_from_slice(&line[at - 1..]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_has_the_form_of_the_version() {
        let map = Answer::Map(vec![("a".into(), Answer::Null)]);
        let answer = Answer::List(vec![Answer::Null, map]);
        for (form, expected) in [
            (Form::Resp2, &b"*2\r\n$-1\r\n*2\r\n$1\r\na\r\n$-1\r\n"[..]),
            (Form::Resp3, b"*2\r\n_\r\n%1\r\n$1\r\na\r\n_\r\n"),
        ] {
            let mut out = Vec::new();
            Reply { out: &mut out, form }.answer(&answer);
            assert_eq!(out, expected);
        }
    }

    #[test]
    fn numbers_are_written_as_std_writes_them() {
        for number in [0, 1, -1, 9, 10, 12_345, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            Reply { out: &mut out, form: Form::Resp2 }.integer(number);
            assert_eq!(out, format!(":{number}\r\n").as_bytes());
        }
    }
}
