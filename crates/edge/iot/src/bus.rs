//! The subscription to EdgeX's system events on an MQTT broker.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use rumqttc::{
    AsyncClient, Broker, Event, MqttOptions, Packet, QoS, SubscribeReasonCode, TlsConfiguration, Transport,
};
use runtime::{BoxError, Chain};

use crate::dock::LeaderState;

/// The maximum message size in bytes. A profile's event contains the whole profile.
const MAX_MESSAGE_BYTES: usize = 8 << 20;
const KEEP_ALIVE_SECONDS: u16 = 10;

/// The MQTT broker that is EdgeX's message bus.
#[derive(Clone)]
pub struct Bus {
    pub host: String,
    pub port: u16,
    /// The CA certificates (PEM) for TLS; none for plain TCP.
    pub ca: Option<Vec<u8>>,
    /// The user name and password.
    pub login: Option<(String, String)>,
    /// EdgeX's `BaseTopicPrefix`, which is `edgex` by default.
    pub base_topic: String,
}

impl fmt::Debug for Bus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bus({}:{})", self.host, self.port)
    }
}

impl LeaderState<'_> {
    /// Maintains the subscription, if a message bus is configured.
    pub(crate) async fn listen_for_events(&self) {
        let Some(bus) = &self.dock.config.bus else { return };
        let mut is_logged = false;
        loop {
            let Err(error) = self.subscribe(bus).await;
            if self.is_subscribed.swap(false, Relaxed) || !is_logged {
                is_logged = true;
                tracing::warn!(?bus, error = %Chain(&*error), "no system events, polling EdgeX instead");
            }
            tokio::time::sleep(self.dock.config.period).await;
        }
    }

    async fn subscribe(&self, bus: &Bus) -> Result<std::convert::Infallible, BoxError> {
        let id = format!("tombolo{}", self.context.env().suffix(12));
        let mut options = MqttOptions::new(id, Broker::tcp(&bus.host, bus.port));
        options
            .set_keep_alive(KEEP_ALIVE_SECONDS)
            .set_max_packet_size(MAX_MESSAGE_BYTES, MAX_MESSAGE_BYTES);
        if let Some((user, password)) = bus.login.clone() {
            options.set_credentials(user, password);
        }
        if let Some(ca) = bus.ca.clone() {
            options.set_transport(Transport::Tls(TlsConfiguration::Simple {
                ca,
                alpn: None,
                client_auth: None,
            }));
        }
        let (client, mut connection) = AsyncClient::builder(options).capacity(1).try_build()?;
        let topic = format!("{}/system-events/core-metadata/#", bus.base_topic);
        client.try_subscribe(topic.as_str(), QoS::AtMostOnce)?;
        loop {
            let event = connection.poll().await?;
            if let Event::Incoming(Packet::SubAck(ack)) = &event {
                if ack.return_codes.contains(&SubscribeReasonCode::Failure) {
                    return Err(format!("the broker rejected the subscription to {topic}").into());
                }
                tracing::info!(?bus, topic, "subscribed to system events");
                self.is_subscribed.store(true, Relaxed);
                // Relist to catch the changes made before the subscription.
                self.needs_list.store(true, Relaxed);
            } else if let Event::Incoming(Packet::Publish(message)) = &event {
                self.on_message(&message.payload);
            }
        }
    }

    fn on_message(&self, message: &[u8]) {
        let Some(event) = iot_plan::event::parse(message) else {
            return self.needs_list.store(true, Relaxed);
        };
        let (kind, name) = (event.kind, event.name.into_boxed_str());
        if event.is_deletion {
            self.last_list(kind).listing.digests.remove(&name);
        }
        let key = (kind, name);
        // Do not queue a name that is in backoff. The dock's own failing write may have caused this event, and queuing
        // the name would cut the backoff short.
        if self.queue.failures(&key) == 0 {
            self.queue.add(key);
        }
    }
}
