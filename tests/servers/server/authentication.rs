//! Support for tests of a server whose password is `secret`.

use crate::common::RawConnection;

/// The reply to a command that is sent before the password.
pub const NOAUTH: &str = "-NOAUTH Authentication required.";

/// The reply to a wrong password or user name.
pub const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

/// Connects to the server at `port`, and sends the password.
pub fn connect_and_authenticate(port: u16) -> RawConnection {
    let mut connection = RawConnection::connect(port);
    connection.check("AUTH secret -> +OK");
    connection
}
