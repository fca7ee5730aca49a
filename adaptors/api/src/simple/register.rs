//! The macro that registers a simple protocol and its listeners.

/// Registers a [`SimpleProtocol`](crate::simple::SimpleProtocol) with its listeners and its [`FrameAdaptor`](crate::FrameAdaptor). Call it outside any function.
///
/// `register_protocol!(Lines, name: "lines", tcp: 7000, websocket: 7001);` adds the TCP listener `lines`, and
/// the listener `lines-ws`, which carries the same byte stream in WebSocket messages at the path `/lines`.
///
/// Both are off until an operator gives them an address, as in `--listen lines=127.0.0.1:7000`, and accept
/// the TLS settings of any listener. The ports are the protocol's usual ones. The name is a lowercase literal.
///
/// Every part after the name is optional. They have this order:
///
/// | Part | Adds |
/// |---|---|
/// | `tcp: PORT` | The listener `NAME`. |
/// | `udp: PORT` | The listener `NAME-udp`. Each peer address is a connection, and the input of `parse` ends with each datagram. |
/// | `websocket: PORT` | The listener `NAME-ws`. |
/// | `http: PORT, routes: FUNCTION` | The listener `NAME-http`; see [`Mount::http`](crate::Mount::http). |
/// | `settings: TYPE` | The section `[protocols.NAME]`, which is checked at startup; see [`Opening::settings`](crate::simple::Opening::settings). |
/// | `listener_settings: FUNCTION` | In place of `settings`, a table `[protocols.NAME.LISTENER]` for each listener; see [`Protocol::listener_settings`](crate::Protocol::listener_settings). |
///
/// # Examples
///
/// If the protocol's clients expect another WebSocket path or a subprotocol, give both:
///
/// ```
/// # use framegate_adaptor_api::{Serve, prelude::*};
/// # #[derive(Default)]
/// # struct Chat;
/// # impl SimpleProtocol for Chat {
/// #     type Context = ();
/// #     fn parse(&mut self, input: &mut Input<'_>, _: &mut Commands<'_, ()>) -> Result<(), ParseError> {
/// #         input.line().map(drop)
/// #     }
/// #     fn write(&mut self, _: Event<'_, ()>, _: &mut Output<'_>) {}
/// # }
/// register_protocol!(Chat, name: "chat", tcp: 7000, websocket: 7001, path: "/", subprotocols: ["chat.v1"]);
///
/// let mount = &Protocol::find("chat").expect("a registered plugin").mounts[1];
/// assert!(matches!(mount.serve, Serve::WebSocket { path: "/", subprotocols: ["chat.v1"], .. }));
/// ```
#[macro_export]
macro_rules! register_protocol {
    (
        $protocol:ty, name: $name:literal
        $(, tcp: $tcp:expr)?
        $(, udp: $udp:expr)?
        $(, websocket: $websocket:expr $(, path: $path:expr, subprotocols: $subprotocols:expr)?)?
        $(, http: $http:expr, routes: $routes:expr)?
        $(, settings: $settings:ty)?
        $(, listener_settings: $listener_settings:expr)?
        $(,)?
    ) => {
        const _: () = {
            const MOUNTS: &[$crate::Mount] = &[
                $($crate::Mount::stream($name, $crate::DefaultListener::Off($tcp), |context| {
                    $crate::internal::open_simple::<$protocol>($name, context, None)
                }),)?
                $($crate::Mount::new(
                    concat!($name, "-udp"),
                    $crate::DefaultListener::Off($udp),
                    $crate::Serve::Datagram(|context| $crate::internal::open_simple_udp::<$protocol>($name, context)),
                ),)?
                $($crate::Mount::websocket(
                    concat!($name, "-ws"),
                    $crate::DefaultListener::Off($websocket),
                    // The first element is the given value, or else the default.
                    [$($path,)? concat!("/", $name)][0],
                    [$(&$subprotocols as &[&str],)? &[] as &[&str]][0],
                    |context, request| Ok($crate::internal::open_simple_websocket::<$protocol>($name, context, request)),
                ),)?
                $($crate::Mount::http(concat!($name, "-http"), $crate::DefaultListener::Off($http), $routes),)?
            ];
            $crate::submit_bundled! {
                $crate::Protocol::new($name, MOUNTS)
                    $(.check(|section| $crate::simple::read_settings::<$settings>(section).map(|_| ())))?
                    $(.listener_settings($listener_settings))?
                    .anonymous_routes()
                    .adaptor(|| $crate::internal::simple_adaptor($name))
            }
        };
    };
}
